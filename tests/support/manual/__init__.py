"""Reading the commands that the manual and the product's messages recommend."""
