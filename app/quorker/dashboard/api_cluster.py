"""The HTTP API of the members."""

from __future__ import annotations

from dataclasses import dataclass

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from quorker.admin.members import change_member, leaders_view, member_rows
from quorker.dashboard.api_errors import json_answer
from quorker.dashboard.guard import user_of
from quorker.dashboard.member_changes import read_node
from quorker.dashboard.pages import Pages
from quorker_core.member.changes import Action, MemberChange


@dataclass(frozen=True, slots=True)
class ClusterApi:
    """Changes answer once they are in force, or with the reason of the leader."""

    pages: Pages

    def routes(self) -> list[Route]:
        member = "/cluster/members/{member_id}"
        return [
            Route("/cluster", self.show),
            Route(member, self.add, methods=["POST"]),
            Route(member, self.remove, methods=["DELETE"]),
            Route(f"{member}/lead", self.lead, methods=["POST"]),
        ]

    async def show(self, request: Request) -> Response:
        """The members as their leader sees them, and the number of jobs by state."""
        frame = await self.pages.frame()
        seen = await leaders_view(self.pages.client, frame["status"])
        return json_answer(
            {
                "leader": seen.leader or None,
                "term": seen.term,
                "survives": frame["survives"],
                "members": member_rows(seen),
                "jobs": frame["counts"],
            }
        )

    async def add(self, request: Request) -> Response:
        """It votes once it has all data."""
        return await self._change(request, Action.ADD, request.query_params.get("address", ""))

    async def remove(self, request: Request) -> Response:
        """For good."""
        return await self._change(request, Action.REMOVE)

    async def lead(self, request: Request) -> Response:
        """Make it the leader."""
        return await self._change(request, Action.LEAD)

    async def _change(self, request: Request, action: Action, address: str = "") -> Response:
        node = read_node(request.path_params["member_id"])
        await change_member(self.pages.connection, user_of(request), MemberChange(action, node, address))
        return json_answer({"id": node, "changed": True})
