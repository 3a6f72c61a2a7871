"""Writes the dashboards of the chart. Run it after a change in this folder:

PYTHONPATH=tests tests/python -m grafana.generate
"""

import json
from pathlib import Path

from grafana_foundation_sdk.cog.encoder import JSONEncoder

from grafana import FOLDER
from grafana.boards import BOARDS


def files() -> dict[Path, str]:
    """Returns the text that each file should have."""
    return {
        FOLDER / f"{name}.json": json.dumps(build(), cls=JSONEncoder, indent=1) + "\n" for name, build in BOARDS.items()
    }


if __name__ == "__main__":
    for path, text in files().items():
        path.write_text(text)
