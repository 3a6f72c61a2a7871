"""The crates install from Git, and type-check for macOS."""

import os
import subprocess

from cluster import REPOSITORY
from packages.installing import MARKS, delivered_after_restart, documented

pytestmark = MARKS

# Nothing that is compiled here is run.
UNOPTIMISED = {"CARGO_PROFILE_DEV_OPT_LEVEL": "0", "CARGO_PROFILE_DEV_DEBUG": "false", "CARGO_INCREMENTAL": "0"}
MACOS = "aarch64-apple-darwin"
# A compiler needs the standard library of its own version, so both come from conda-forge.
MACOS_RUST = "1.96.0"


def test_raftmq_type_checks_for_macos(tmp_path):
    rust = tmp_path / "rust"
    create = ["micromamba", "create", "--quiet", "--yes", "--channel", "conda-forge", "--prefix", rust]
    subprocess.run([*create, f"rust={MACOS_RUST}", f"rust-std-{MACOS}={MACOS_RUST}"], check=True)
    # Compiling jemalloc needs Apple's SDK. A check links nothing, so an empty library will do.
    jemalloc = tmp_path / "libjemalloc.a"
    jemalloc.write_text("!<arch>\n")
    environment = {"PATH": f"{rust}/bin:{os.environ['PATH']}", "JEMALLOC_OVERRIDE": str(jemalloc)}
    # Nor does it need the C and assembly of ring.
    environment |= {f"{tool}_{MACOS}": "true" for tool in ("CC", "AR")}

    command = ["cargo", "check", "--locked", "--package", "raftmq", "--target", MACOS, "--target-dir", tmp_path / "out"]
    checked = subprocess.run(command, cwd=REPOSITORY, env=os.environ | UNOPTIMISED | environment, check=False)
    assert checked.returncode == 0


def test_cargo_installs_the_last_commit_from_a_git_url(tmp_path):
    command = documented("## Cargo").replace("URL", REPOSITORY.as_uri())
    subprocess.run(["sh", "-c", command], cwd=tmp_path, env=os.environ | {"CARGO_INSTALL_ROOT": tmp_path}, check=True)
    assert delivered_after_restart(tmp_path / "bin/raftmq", tmp_path, "from git") == "from git"
