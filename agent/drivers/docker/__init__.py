"""The Docker driver. Start at driver.py."""
