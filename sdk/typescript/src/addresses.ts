/**
 * Reads the addresses of nodes, in the forms that the command line accepts.
 *
 * URL libraries end the credentials at a "/", "?" or "#", and take the first part of such a password for a host or a
 * port. So this file splits addresses itself, and its errors quote nothing of a list that has credentials.
 */

import { invalid, type InvalidError } from "./errors.js";

export const DEFAULT_PORT = 4222;
export const LOOPBACK = "127.0.0.1";

export interface Address {
  /** It has no credentials, so it may appear in errors. */
  url: URL;
  /** A user without a password is a token. */
  credentials?: { user: string; password?: string };
}

const ADDRESS =
  /^(?:(?<scheme>nats|tls|wss?):\/\/)?(?:(?<login>[^/?#]*)@)?(?<place>[^/?#@]+)(?<path>[/?#][^@]*)?$/i;
const PLACE = /^(?<host>[\p{L}\p{N}_.-]*|\[[\w:.]+\])(?::(?<port>\d{1,5}))?$/u;
/** Resolvers take such a name for an IPv4 address, even if it is not a whole one. */
const NUMERIC_HOST = /(^|\.)(\d+|0x[\da-f]*)\.?$/;

export function parseAddresses(servers: string | number | string[]): Address[] {
  const joined = [servers].flat().join(",");
  const texts = joined
    .split(",")
    .map((text) => text.trim())
    .filter(Boolean);
  if (texts.length === 0) throw invalid("the list of servers is empty");
  // Without a scheme in front, credentials may have begun before the comma.
  if (texts.slice(1).some((text) => text.includes("@") && !text.includes("://"))) throw unreadableCredentials();
  return texts.map((text) => {
    const address = parse(text);
    if (!address) throw joined.includes("@") ? unreadableCredentials() : invalidAddress(text);
    return address;
  });
}

export function isWebSocket({ protocol }: URL): boolean {
  return protocol === "ws:" || protocol === "wss:";
}

export function isLoopback(hostname: string): boolean {
  return /^(localhost|127(\.\d+){3}|\[?::1\]?)$/.test(hostname);
}

function parse(text: string): Address | undefined {
  const { scheme = "nats", login, place, path = "" } = ADDRESS.exec(text)?.groups ?? {};
  const parts = place && PLACE.exec(place.replace(/^\d+$/, ":$&"))?.groups;
  if (!parts) return undefined;
  const host = parts.host.toLowerCase() || LOOPBACK;
  if (NUMERIC_HOST.test(host) && URL.parse(`http://${host}`)?.hostname !== host) return undefined;
  const url = URL.parse(`${scheme}://${host}:${parts.port ?? ""}${path}`);
  if (!url) return undefined;
  if (!isWebSocket(url)) url.port ||= String(DEFAULT_PORT);
  if (!login) return { url };
  const [user, ...password] = login.split(":").map(unescape);
  return { url, credentials: password.length > 0 ? { user, password: password.join(":") } : { user } };
}

/** Unlike `decodeURIComponent`, this accepts a password with a percent sign that escapes nothing. */
function unescape(text: string): string {
  return new URLSearchParams(`text=${text.replace(/[+&]/g, encodeURIComponent)}`).get("text") ?? "";
}

function unreadableCredentials(): InvalidError {
  return invalid(
    "an address with credentials is not valid; write it like nats://user:password@n1:4222, with its scheme also in " +
      "a list, and percent-encode the credentials, such as %2F for '/', %3F for '?', %23 for '#' and %2C for ','",
  );
}

/** Leaves out a query, and whatever follows a colon unless it is a port, because the host may be missing. */
function invalidAddress(text: string): InvalidError {
  const shown = text.replace(/([?#]|:(?!\/\/|\d+$)).*/s, "$1…");
  return invalid(`${shown} is not the client address of a node, such as 4222, n1, tls://n1 or ws://n1:8222/nats`);
}
