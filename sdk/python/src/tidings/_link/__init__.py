"""The link to the node, through the public interface of nats-py. It knows no feature of the SDK."""
