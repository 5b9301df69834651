"""Answer `swarmd status` and `explain`, so that the commands only print."""
