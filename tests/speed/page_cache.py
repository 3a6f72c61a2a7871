"""Keeps the page cache full, as it is under a broker that has run for an hour.

A write then takes a page that has held other data. The first use of a page can cost a virtual machine several
times as much.
"""

import contextlib
import os
import pathlib
import re
import tempfile

CHUNK_BYTES = 1 << 30


def free_bytes() -> int:
    (kib,) = re.findall(r"^MemFree: +(\d+)", pathlib.Path("/proc/meminfo").read_text(), re.MULTILINE)
    return int(kib) << 10


def evict(folder: pathlib.Path) -> None:
    """Drops the synced pages of all files below a folder, as if newer data had displaced them."""
    for path in folder.rglob("*"):
        # A broker deletes files at any time.
        with contextlib.suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class Ballast(contextlib.ExitStack):
    """A file of holes. Reading it takes pages, and no time or space of the disk."""

    def __init__(self, folder: pathlib.Path) -> None:
        super().__init__()
        self.file = self.enter_context(tempfile.TemporaryFile(dir=folder))  # noqa: SIM115
        self.sink = self.enter_context(pathlib.Path(os.devnull).open("wb"))  # noqa: SIM115

    def fill(self) -> None:
        """Reads as many new holes as there is free memory."""
        at = os.fstat(self.file.fileno()).st_size
        end = at + free_bytes()
        self.file.truncate(end)
        while at < end:
            at += os.sendfile(self.sink.fileno(), self.file.fileno(), at, CHUNK_BYTES)
