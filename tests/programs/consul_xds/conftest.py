"""Makes the fleets of the suite `migration` importable."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parent.parent / "migration"))
