"""The steps of deploying a stack that need the user's machine or terminal."""
