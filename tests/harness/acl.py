"""ACL settings and tokens for a test site."""
import os
from typing import Any

from .agent import Agent, Config

MASTER = "5f1d3c7e-0000-4000-8000-00000000000f"  # the management token
READ_CATALOG = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }'


def settings(tokens: dict[str, str] | None = None, **more: Any) -> Config:
    """Returns the configuration for ACLs that deny by default."""
    return {"acl": {"enabled": True, "default_policy": "deny", "tokens": tokens or {}, **more}}


def create_policy(server: Agent, rules: str) -> str:
    """Creates a policy with a random name, and returns its ID."""
    body = {"Name": "p" + os.urandom(6).hex(), "Rules": rules}
    return str(server.call("PUT", "/v1/acl/policy", body)["ID"])


def grant(server: Agent, rules: str, **fields: Any) -> str:
    """Creates a token with these rules and further fields of the API, and returns its secret."""
    body = {"Policies": [{"ID": create_policy(server, rules)}], **fields}
    return str(server.call("PUT", "/v1/acl/token", body)["SecretID"])


def token_of(server: Agent, secret: str) -> Any:
    return server.call("GET", "/v1/acl/token/self", token=secret)


def known(server: Agent, secret: str) -> bool:
    return status(server, "/v1/acl/token/self", secret) == 200


def revoke(server: Agent, secret: str) -> None:
    server.call("DELETE", "/v1/acl/token/" + token_of(server, secret)["AccessorID"])


def status(
    server: Agent, path: str, token: str | None, method: str = "GET", body: Any = None
) -> int:
    """Returns the HTTP status of a request with this token."""
    return server.request(method, path, body, token=token)[0]
