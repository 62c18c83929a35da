import pytest


@pytest.fixture(autouse=True)
def server(permitd_url: str) -> None:
    """Gives each case a server of its own, which clients without a URL use."""
