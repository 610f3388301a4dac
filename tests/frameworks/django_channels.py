"""Two consumers of Django Channels, one at each node, talk in a group, and one answers the other directly."""

import asyncio
from typing import Any

from asgiref.testing import ApplicationCommunicator
from channels.generic.websocket import AsyncWebsocketConsumer
from channels.layers import get_channel_layer
from django.conf import settings
from nodes import n1, n2

PATIENCE = 30

# The two layers stand for two servers, each of which would have only the layer "default".
settings.configure(
    CHANNEL_LAYERS={
        alias: {"BACKEND": "channels_nats.NatsChannelLayer", "CONFIG": {"servers": [node.nats_url]}}
        for alias, node in {"default": n1, "second": n2}.items()
    }
)


class Chat(AsyncWebsocketConsumer):
    groups = ("lobby",)

    async def receive(self, text_data: str) -> None:
        await self.channel_layer.group_send("lobby", {"type": "said", "text": text_data, "author": self.channel_name})

    async def said(self, event: dict[str, Any]) -> None:
        if event["author"] != self.channel_name:
            await self.send(event["text"])
            await self.channel_layer.send(event["author"], {"type": "seen"})

    async def seen(self, event: dict[str, Any]) -> None:
        await self.send("seen")


class SecondChat(Chat):
    channel_layer_alias = "second"


async def open_page(consumer: type[Chat]) -> ApplicationCommunicator:
    page = ApplicationCommunicator(consumer.as_asgi(), {"type": "websocket", "path": "/"})
    await page.send_input({"type": "websocket.connect"})
    assert (await page.receive_output(PATIENCE))["type"] == "websocket.accept"
    return page


async def main() -> None:
    bob = await open_page(SecondChat)
    await n1.wait_for_member("channels.grp.lobby")
    ann = await open_page(Chat)

    for author, reader in [(ann, bob), (bob, ann)]:
        await author.send_input({"type": "websocket.receive", "text": "good news"})
        assert (await reader.receive_output(PATIENCE))["text"] == "good news"
        assert (await author.receive_output(PATIENCE))["text"] == "seen"

    for page in (ann, bob):
        await page.send_input({"type": "websocket.disconnect", "code": 1000})
        await page.wait(PATIENCE)
    for alias in settings.CHANNEL_LAYERS:
        await get_channel_layer(alias).close()


asyncio.run(main())
