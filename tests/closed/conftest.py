import pytest

from closed.machines import Machines


@pytest.fixture
def machines(tmp_path):
    with Machines(tmp_path) as both:
        yield both
