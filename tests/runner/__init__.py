"""Run the stages of deploy/test and summarize them."""
