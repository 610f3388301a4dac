// Stands in for a language model: it slowly repeats the prompt in capitals.

import { setTimeout as sleep } from "node:timers/promises";

export async function* generate(prompt: string, signal: AbortSignal): AsyncGenerator<string> {
  for (const letter of prompt.toUpperCase()) yield await sleep(100, letter, { signal });
}
