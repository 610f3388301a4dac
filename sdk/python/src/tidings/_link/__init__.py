"""The link to the node: an asyncio protocol, and reconnects. It knows no feature of the SDK."""
