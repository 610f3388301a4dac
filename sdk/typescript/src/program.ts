/** Finds the program `tidings`, which npm has installed as the package for this platform. */

import { createRequire } from "node:module";
import { UnavailableError } from "./errors.js";

/** Returns the path of the program `tidings`: the one that `TIDINGS_BIN` names, or else the packaged one. */
export function findProgram(): string {
  return process.env.TIDINGS_BIN || packagedProgram();
}

export function packagedProgram(): string {
  const name = `@tidings/${process.platform}-${process.arch}`;
  try {
    // A bundle in the format of an ES module has no `__filename`.
    return createRequire(typeof __filename === "string" ? __filename : process.argv[1]).resolve(`${name}/bin/tidings`);
  } catch {
    const problem = /(linux|darwin)-(x64|arm64)$/.test(name)
      ? `the program is in the package ${name}, which is not installed; install it beside tidings`
      : "the npm packages have no program for this platform; use WSL on Windows, build it with Rust elsewhere";
    throw new UnavailableError("unavailable", `${problem}, or connect to a node that is already running`);
  }
}
