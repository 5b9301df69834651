"""The variables that programs get by default. `swarmd start` reads them without loading the API."""

from typing import Final

UNBUFFERED: Final = "PYTHONUNBUFFERED"
