/**
 * Asks Linux which users own the TCP sockets of this machine. Other systems show no sockets.
 *
 * The kernel lists listeners first, so finding one takes a few milliseconds however many connections there are.
 * Finding a connection takes a pass over all of them.
 */

import { closeSync, openSync, readSync } from "node:fs";
import { endianness } from "node:os";

export interface Socket {
  uid: number;
  /** It is 0 if no process has the socket, as in TIME_WAIT. The uid then means nothing. */
  inode: number;
}

const TABLES = ["/proc/net/tcp", "/proc/net/tcp6"];
const LISTEN = "0A";
const READ_BYTES = 4096;
/** 127.0.0.1 and 0.0.0.0, both also within IPv6, and `::`. */
const REACHED_AT_LOOPBACK = new Set(
  ["7F000001", "00000000"].flatMap((ipv4) => [ipv4, `FFFF${ipv4}`.padStart(32, "0"), "0".repeat(32)]).map(asListed),
);

/** Returns the sockets that accept connections to 127.0.0.1, by their ports. It stops early at `untilPort`. */
export function listeners(untilPort?: number): Map<number, Socket> {
  const found = new Map<number, Socket>();
  for (const table of TABLES) {
    for (const line of lines(table)) {
      const row = rowOf(line);
      if (row[3] !== LISTEN) break;
      const [host, digits] = row[1].split(":");
      const port = parseInt(digits, 16);
      if (REACHED_AT_LOOPBACK.has(host) && !found.has(port)) found.set(port, socketOf(row));
      if (port === untilPort && found.has(port)) return found;
    }
  }
  return found;
}

/** Returns the sockets with this port that are connected to `peerPort`, whatever their IP addresses are. */
export function connected(port: number, peerPort: number): Socket[] {
  const ends = [port, peerPort].map((end) => `:${end.toString(16).toUpperCase().padStart(4, "0")}`);
  const rows = TABLES.flatMap((table) => [...lines(table)].filter((line) => line.includes(ends[1])).map(rowOf));
  return rows.filter((row) => row[1].endsWith(ends[0]) && row[2].endsWith(ends[1])).map(socketOf);
}

/** Reads only as far as the caller does, and leaves out the heading. */
function* lines(table: string): Generator<string> {
  let file: number;
  try {
    file = openSync(table, "r");
  } catch (error) {
    if (["ENOENT", "EACCES", "EPERM", "ERR_ACCESS_DENIED"].includes((error as { code: string }).code)) return;
    throw error;
  }
  try {
    const buffer = Buffer.alloc(READ_BYTES);
    let rest = "";
    for (let count; (count = readSync(file, buffer)) > 0; ) {
      const parts = (rest + buffer.toString("latin1", 0, count)).split("\n");
      rest = parts.pop() ?? "";
      yield* parts.filter((line) => line.includes(":"));
    }
  } finally {
    closeSync(file);
  }
}

function rowOf(line: string): string[] {
  return line.trim().split(/ +/);
}

function socketOf(row: string[]): Socket {
  return { uid: Number(row[7]), inode: Number(row[9]) };
}

function asListed(address: string): string {
  return endianness() === "LE" ? Buffer.from(address, "hex").swap32().toString("hex").toUpperCase() : address;
}
