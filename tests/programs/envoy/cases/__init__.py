"""The table of cases that Envoy and Tribune's proxy must decide alike.

| service | protocol | instances |
|---|---|---|
| `api` | http | `v1` and `v2`, each in a subset of that name |
| `admin` | http | `admin` |
| `db` | tcp | `db` |
| `down` | http | one, which is critical |

The callers are `web` and `c++.v1`. The default policy allows all calls.
"""

from .intentions import INTENTIONS, KNOWN_DIFFERENCES
from .routing import ROUTING

CASES = ROUTING + INTENTIONS + KNOWN_DIFFERENCES
