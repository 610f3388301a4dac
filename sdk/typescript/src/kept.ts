/** Reads the kept message of a topic. */

import type { Msg } from "@nats-io/transport-node";
import type { Connection } from "./connection.js";
import { UnknownTargetError } from "./errors.js";
import { Message } from "./message.js";
import type { CallOptions } from "./waiting.js";
import { checked } from "./wire.js";

/** It arrives as an answer, whose subject is the agent's inbox. */
class KeptMessage extends Message {
  readonly #topic: string;

  constructor(answer: Msg, connection: Connection, topic: string) {
    super(answer, connection);
    this.#topic = topic;
  }

  override get topic(): string {
    return this.#topic;
  }
}

export async function getKept(connection: Connection, topic: string, options: CallOptions) {
  const { requests } = connection;
  const subject = `$TIDINGS.get.${checked(topic)}`;
  const take = (answer: Msg): Message => new KeptMessage(answer, connection, topic);
  return requests.repeat(subject, options, async (signal) => {
    try {
      return await requests.exchange(subject, "", { timeout: options.timeout, signal }, take);
    } catch (error) {
      if (error instanceof UnknownTargetError) return undefined;
      throw error;
    }
  });
}
