"""How long a client waits for a slow server. deploy/clients/PROTOCOL.md explains the rule. All times are in seconds."""

import math

from ._request import Asked

PATIENCE_MIN = 2.0
PATIENCE_MAX = 5.0
# A new leader keeps a waiter's place for 4 s.
WAITER_PATIENCE = 2.5
# A change of leader can make a healthy server this slow.
FAILOVER_TIME = 3.0
# A holder needs this long to get past a frozen server.
RECONNECT_TIME = 1.5
RENEWAL_SLACK_MIN = 0.5


def patience(a: Asked, time: float) -> float:
    """How long from this time on a new server may take to welcome the client, or to answer about a request."""
    if a.releasing:
        return 0
    if a.granted:
        # Another call can take an exclusive key 3 s after a disconnect, so its holder cannot wait.
        return 0 if a.has_exclusive_key else min((a.until - time) * 3 / 4, PATIENCE_MAX)
    return WAITER_PATIENCE if a.message.get("place") else 0


def is_renewal_overdue(a: Asked, time: float) -> bool:
    """Whether another server should be tried. A renewal is due at each third of the TTL."""
    ttl: float = a.grant.get("ttl_ms", math.inf) / 1000
    slack = max(ttl / 10, RENEWAL_SLACK_MIN)
    spare = a.until - a.renewal_due
    late = time > a.renewal_due + max(slack, min(spare / 2, spare - RECONNECT_TIME, FAILOVER_TIME))
    attaching = not a.attached and time <= a.asked + max(patience(a, a.asked), min(2 * slack, PATIENCE_MIN))
    return late and not attaching and not a.final
