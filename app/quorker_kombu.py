"""Makes `quorker://` a broker URL.

kombu finds serializers by entry points, but transports only in a table of its own. Celery always
loads the serializers. So this module offers one, and adds the transport to the table. It imports
nothing of quorker, because it is loaded wherever kombu is.
"""

import json
from typing import Final

from kombu.transport import TRANSPORT_ALIASES

TRANSPORT_ALIASES.setdefault("quorker", "quorker.contrib.celery.transport:Transport")

SERIALIZER: Final = (json.dumps, json.loads, "application/x-quorker-json", "utf-8")
"""This serializer is never used. Workers refuse its content type unless `accept_content` has it."""
