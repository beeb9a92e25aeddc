"""Login requests and responses, and the RPC requests for auth methods and binding rules."""

import msgspec

from nomadpy.models.access.auth_method import AuthMethod, BindingRule
from nomadpy.models.base import Wire
from nomadpy.models.envelope import WriteOptions


class LoginRequest(Wire, frozen=True, kw_only=True):
    """ACLLoginRequest. `login_token` is a JWT from the identity provider."""

    auth_method_name: str = ""
    login_token: str = ""

    def __repr__(self) -> str:
        """Omit the token from logs."""
        return f"LoginRequest(auth_method_name={self.auth_method_name!r})"


class AuthURLRequest(Wire, frozen=True, kw_only=True):
    """ACLOIDCAuthURLRequest. The caller generates `client_nonce`, and sends it again to complete the login."""

    auth_method_name: str = ""
    redirect_uri: str = ""
    client_nonce: str = ""

    def __repr__(self) -> str:
        """Return a representation that is safe to log."""
        return f"AuthURLRequest(auth_method_name={self.auth_method_name!r})"


class CompleteAuthRequest(Wire, frozen=True, kw_only=True):
    """ACLOIDCCompleteAuthRequest. state, code, iss: as the provider sent them to the redirect URI."""

    auth_method_name: str = ""
    client_nonce: str = ""
    state: str = ""
    code: str = ""
    iss: str = ""
    redirect_uri: str = ""

    def __repr__(self) -> str:
        """Omit the code from logs."""
        return f"CompleteAuthRequest(auth_method_name={self.auth_method_name!r})"


class _Call(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    options: WriteOptions = WriteOptions()


class AuthMethodWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    method: AuthMethod


class BindingRuleWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Updates a binding rule, or creates it if it has no ID."""

    rule: BindingRule


class Login(_Call, frozen=True, kw_only=True, omit_defaults=True):
    request: LoginRequest


class AuthURL(_Call, frozen=True, kw_only=True, omit_defaults=True):
    request: AuthURLRequest


class CompleteAuth(_Call, frozen=True, kw_only=True, omit_defaults=True):
    request: CompleteAuthRequest
