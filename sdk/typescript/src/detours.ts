/**
 * Chooses the connection for a new stream.
 *
 * Open streams keep an agent on its draining node. So new streams take a detour, which is a connection to another node
 * that carries nothing else. The agent can then move when its old streams have ended.
 */

import type { Connection } from "./connection.js";
import type { Link, Observer } from "./link.js";
import { startTimer } from "./runtime.js";
import { abortable } from "./waiting.js";

/** A stream that has waited this long for a detour begins on the draining node. */
const DIAL_WAIT_MS = 1_000;
const DIAL_PAUSE_MS = 2_000;
const IDLE_CHECK_MS = 1_000;

const pause = (milliseconds: number) => new Promise<void>((resolve) => startTimer(resolve, milliseconds));
const takesStreams = (link: Link) => link.isUp && !link.isDraining;

export class Detours implements Observer {
  readonly #main: Connection;
  /** There are several only if the node of a detour drains too. */
  readonly #open = new Set<Connection>();
  #dialling: Promise<void> | undefined;

  constructor(main: Connection) {
    this.#main = main;
    main.link.observers.add(this);
  }

  /** Send the request at once, because an idle detour may close. */
  async choose(signal: AbortSignal): Promise<Connection> {
    if (!this.#main.link.isLingering) return this.#main;
    if (!this.#usable) await abortable((this.#dialling ??= Promise.race([this.#dial(), pause(DIAL_WAIT_MS)])), signal);
    return this.#usable ?? this.#main;
  }

  async closing(): Promise<void> {
    await Promise.allSettled([...this.#open].map((detour) => detour.close({})));
  }

  closed(): void {
    for (const { link } of this.#open) void link.close();
  }

  get #usable(): Connection | undefined {
    return [...this.#open].find(({ link }) => takesStreams(link));
  }

  async #dial(): Promise<void> {
    const { client } = this.#main.link;
    const others = client.getServers().filter(({ listen }) => listen !== client.getServer());
    // A single address may belong to a load balancer.
    for (const server of others.length > 0 ? others : client.getServers()) {
      const detour = await this.#main.openSibling(server).catch(() => {});
      if (client.isClosed()) return detour?.link.close();
      if (detour) void this.#keep(detour);
      if (this.#usable) return void (this.#dialling = undefined);
    }
    startTimer(() => (this.#dialling = undefined), DIAL_PAUSE_MS);
  }

  async #keep(detour: Connection): Promise<void> {
    const { link, requests } = detour;
    this.#open.add(detour);
    do await pause(IDLE_CHECK_MS);
    while (link.isBusy || requests.hasOpen || (this.#main.link.isLingering && takesStreams(link)));
    this.#open.delete(detour);
    await link.close();
  }
}
