"""What larger teams need: single sign-on, job policies and several regions."""
