"""Building and installing this version of swarmd and earlier releases."""
