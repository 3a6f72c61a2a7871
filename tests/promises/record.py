"""Records a release: its data and archive in a new folder of `recorded`, and its interface in `offered`.

tests/python tests/promises/record.py target/release/raftmq target/release/raftmq-operator

The data of a release that has its folder already stays as it is.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[1] / folder) for folder in ("", "e2e")]
# As in tests/conftest.py.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"

import cluster as e2e
from promises import OFFERED, RECORDED, documented, rights, scripting
from promises.contents import contents, contents_after_restore, only_archive, restored
from promises.deployment import JUST_AFTER, Deployment
from promises.interface import OBSERVERS, Version
from promises.workload import store_everything

PACKED_BYTES_MAX = 256 << 10


def write_lines(path: Path, lines: Iterable[str]) -> None:
    path.write_text("".join(f"{line}\n" for line in sorted(set(lines))))


def record_data(program: str, scratch: Path) -> Path:
    recording = scratch / "recording"
    recording.mkdir()
    store_everything(Deployment(program, scratch))
    pack = ["tar", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime=2026-01-01 12:00Z"]
    for file, folder in (("data.tar.xz", "data"), ("archive.tar.xz", "bucket")):
        subprocess.run([*pack, "-cJf", recording / file, "-C", scratch, folder], check=True)
        assert (recording / file).stat().st_size < PACKED_BYTES_MAX, f"{file} is too large for the repository"

    deployment = restored(recording, program, Path(tempfile.mkdtemp(dir=scratch)))
    with deployment.running(JUST_AFTER):
        write_lines(recording / "contents.txt", contents(deployment))
    empty = only_archive(recording, program, Path(tempfile.mkdtemp(dir=scratch)))
    write_lines(recording / "restored.txt", contents_after_restore(empty))
    return recording


def record_interface(program: str, operator: str, source: Path, recording: Path) -> None:
    for observe in OBSERVERS:
        with e2e.temporary_folder() as scratch:
            lines = observe(Version(restored(recording, program, scratch), operator, source))
            write_lines(OFFERED / f"{observe.__name__}.txt", documented.only(observe.__name__, lines, source))
    for of_scripts in [*scripting.OBSERVERS, rights.least_rights]:
        write_lines(OFFERED / f"{of_scripts.__name__}.txt", of_scripts(program))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("raftmq", type=Path)
    parser.add_argument("operator", type=Path)
    parser.add_argument("--source", type=Path, default=e2e.REPOSITORY, help="the checkout of the programs")
    parser.add_argument("--release", help="its number, if the program tells another")
    arguments = parser.parse_args()
    program, operator = str(arguments.raftmq.resolve()), str(arguments.operator.resolve())
    folder = RECORDED / (arguments.release or subprocess.check_output([program, "--version"], text=True).split()[1])
    if not folder.exists():
        with e2e.temporary_folder() as scratch:
            shutil.copytree(record_data(program, scratch), folder)
    record_interface(program, operator, arguments.source, folder)


if __name__ == "__main__":
    main()
