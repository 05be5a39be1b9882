"""What keeps the drafts of `ferry init` from working, so that the owner needs further advice."""

from collections.abc import Iterable
from dataclasses import replace

from .choices import Service, stream
from .model import Refusal

# The header that clients send, and the status of a call without it.
HEADERS = {
    "tenant": ("x-tenant", "blue", "PERMISSION_DENIED"),
    "token": ("authorization", "Bearer drawn", "UNAUTHENTICATED"),
}
# Each text of the load contains this, and no drafted one does.
TEXT_MARK = "text "


def with_obstacle(seed: int, service: Service) -> Service:
    obstacles = ["none", "text_format", *HEADERS]
    if service.is_read:
        obstacles.append("unknown_verb")
    return replace(service, obstacle=stream(seed, "obstacle").choice(obstacles))


def client_headers(service: Service) -> dict[str, str]:
    if service.obstacle not in HEADERS:
        return {}
    name, value, _ = HEADERS[service.obstacle]
    return {name: value}


def check_request(service: Service, headers: dict[str, str], texts: Iterable[str]) -> None:
    """Refuses a request that no client would send."""
    if service.obstacle in HEADERS:
        name, value, code = HEADERS[service.obstacle]
        if headers.get(name) != value:
            raise Refusal(code, "the caller is unknown")
    if service.obstacle == "text_format" and any(text and TEXT_MARK not in text for text in texts):
        raise Refusal("INVALID_ARGUMENT", "the text is malformed")
