"""The errors that the UI's forms handle instead of only showing them."""

from nomadpy.api_client.errors import CliError


class ChangedError(CliError):
    """The object is no longer the version that the user saw, or a new object's name is in use."""


class NeedsConsentError(CliError):
    """The message is a warning. The operation proceeds if it is repeated with that text as its consent."""


def require_consent(warning: str, consent: str) -> None:
    """Raise NeedsConsentError unless the user has accepted this warning."""
    if warning != consent:
        raise NeedsConsentError(warning)
