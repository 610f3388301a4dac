/** Replaces the files that need an operating system: ../tcp.ts, ../program.ts and ../shutdown.ts. */

import { invalid } from "../errors.js";

export function connectByTcp(): never {
  throw invalid('a browser connects only by WebSocket, so pass an address such as servers: "ws://127.0.0.1:8222/nats"');
}

export function findProgram(): never {
  throw invalid("a browser cannot run a node");
}

export function runUntilSignal(agent: { closed(): Promise<void> }): Promise<void> {
  return agent.closed();
}
