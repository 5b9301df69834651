import pytest


@pytest.fixture(scope="module")
def layered():
    return True
