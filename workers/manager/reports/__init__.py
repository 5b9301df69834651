"""Components that observe the cluster and notify operators. They do not change what runs."""
