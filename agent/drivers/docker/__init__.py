"""The Docker driver. Start at driver.py."""

from nomadpy._compat import keep_former_attributes

keep_former_attributes(__name__)
