// The two nodes that `tests/frameworks/run` has started for a program.

import { setTimeout as sleep } from "node:timers/promises";

type Node = { client: string; http: string };

export const [n1, n2] = JSON.parse(process.argv[2]) as [Node, Node];

/** Waits until the node knows a subscriber of the topic. */
export async function waitForMember(node: Node, topic: string): Promise<void> {
  for (;;) {
    const response = await fetch(`http://${node.http}/v1/topics/${encodeURIComponent(topic)}/members`);
    const members = (await response.json()) as unknown[];
    if (members.length > 0) return;
    await sleep(20);
  }
}
