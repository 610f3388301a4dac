"""An A2A client at n1 sends messages and broadcasts to A2A agents at n2, over AGNTCY's NATS transport."""

import asyncio

from a2a.helpers import get_stream_response_text, new_text_message
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.events import EventQueue
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.tasks import InMemoryTaskStore
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, Role, SendMessageRequest
from agntcy_app_sdk.factory import AgntcyFactory
from agntcy_app_sdk.semantic.a2a.client.config import ClientConfig, NatsTransportConfig
from agntcy_app_sdk.semantic.a2a.server.card_bootstrap import InterfaceTransport
from nodes import n1, n2


class Shouter(AgentExecutor):
    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        await event_queue.enqueue_event(new_text_message(context.get_user_input().upper()))

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        raise NotImplementedError


async def main() -> None:
    factory = AgntcyFactory()
    names = ["shouter", "crier"]
    sessions = [factory.create_app_session() for _ in names]
    for name, session in zip(names, sessions, strict=True):
        interface = AgentInterface(protocol_binding=InterfaceTransport.NATS_PATTERNS, url=f"{n2.nats_url}/{name}")
        card = AgentCard(name=name, version="1", capabilities=AgentCapabilities(), supported_interfaces=[interface])
        handler = DefaultRequestHandler(agent_executor=Shouter(), task_store=InMemoryTaskStore(), agent_card=card)
        await session.add_a2a_card(card, handler).start()
        await n1.wait_for_member(name)

    config = ClientConfig(nats_config=NatsTransportConfig(endpoint=n1.nats_url))
    client = await factory.a2a(config).create(card)
    request = SendMessageRequest(message=new_text_message("good news", role=Role.ROLE_USER))
    answers = [get_stream_response_text(event) async for event in client.send_message(request)]
    assert answers == ["GOOD NEWS"], answers

    # For each broadcast, the client and the agents subscribe to new topics and use them at once.
    for _ in range(50):
        responses = await client.broadcast_message(request, recipients=names, timeout=30)
        assert [response.message.parts[0].text for response in responses] == ["GOOD NEWS"] * 2, responses

    await client.close()
    for session in sessions:
        await session.stop_all_sessions()


asyncio.run(main())
