/** Puts together the characters of UTF-8 that a writer has split between chunks. */

/** The first bytes of a character that the next chunk continues. It is `undefined` after a gap. */
export type Unfinished = readonly number[] | undefined;

export const UNFINISHED_BYTES_MAX = 3;

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** Returns the characters that end in `data`, except for one whose start is lost. */
export function textOf(before: Unfinished, data: Uint8Array): string {
  let bytes = data;
  if (!before) {
    let start = 0;
    while (start < UNFINISHED_BYTES_MAX && isContinuation(data[start])) start++;
    bytes = data.subarray(start);
  } else if (before.length > 0) {
    bytes = new Uint8Array(before.length + data.length);
    bytes.set(before);
    bytes.set(data, before.length);
  }
  return decoder.decode(bytes.subarray(0, bytes.length - unfinishedCount(bytes)));
}

export function unfinishedAfter(before: Unfinished, data: Uint8Array): Unfinished {
  if (data[data.length - 1] < 0x80) return [];
  if (!before && data.length < UNFINISHED_BYTES_MAX && data.every(isContinuation)) return undefined;
  const tail = [...(before ?? []), ...data.subarray(-UNFINISHED_BYTES_MAX)];
  return tail.slice(tail.length - unfinishedCount(tail));
}

function unfinishedCount(bytes: ArrayLike<number>): number {
  for (let count = 1; count <= Math.min(UNFINISHED_BYTES_MAX, bytes.length); count++) {
    const byte = bytes[bytes.length - count];
    if (!isContinuation(byte)) return count < characterLength(byte) ? count : 0;
  }
  return 0;
}

function characterLength(firstByte: number): number {
  if (firstByte < 0xc2 || firstByte > 0xf4) return 1;
  return firstByte < 0xe0 ? 2 : firstByte < 0xf0 ? 3 : 4;
}

function isContinuation(byte: number): boolean {
  return (byte & 0xc0) === 0x80;
}
