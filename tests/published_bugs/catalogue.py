"""Lists the published bugs, and installs each set of library versions under .libraries/."""

import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).absolute().parent
LIBRARIES = HERE.parents[1] / ".libraries"  # Building the site empties .cache.
HANGS = "does not end"
BUGS = {  # a simulation with packages, the words of its failure, and the same for the fix
    "redis-reply": ("redis_reply redis==4.5.1", "asked for", "redis_reply redis==4.5.5"),
    "redis-pool": ("redis_pool redis==5.0.1", HANGS, "redis_pool redis==5.0.2"),
    "half-open": ("half_open redis==4.5.5", "subscribed again", "with_keepalive redis==4.5.5"),
    "tinydb": ("tinydb tinydb==3.8.1", "issued twice", "tinydb tinydb==3.9.0"),
    "smtp": ("smtp aiosmtplib==3.0.1 aiosmtpd", "SMTP.connect", "smtp aiosmtplib==5.1.3 aiosmtpd"),
    "httpcore-1.0": ("httpx_pool httpx==0.28.1 httpcore==1.0.9", "PoolTimeout", "httpx_pool httpx2"),
    "cachetools": ("unlocked_cache cachetools==8.0.6", "KeyError", "locked_cache cachetools==8.0.6"),
    "portalocker": ("redis_lock portalocker==4.1.0", "two holders", "redis_lock portalocker==4.2.0"),
    "aiohttp": ("aiohttp_pool aiohttp==3.10.10", HANGS, ""),  # Later versions lose a wake-up too.
}
SECOND_BUGS = {"tinydb": "JSONDecodeError"}
"""For a simulation, the words of another bug, which the fixed version has too."""


def installed(*packages):
    """Return the folder of these packages. Its name tells the simulator that they are libraries."""
    folder = LIBRARIES / "+".join(packages) / "site-packages"
    if not folder.exists():
        subprocess.check_call([sys.executable, "-m", "pip", "install", "-q", "--target", folder, *packages])
    return str(folder)
