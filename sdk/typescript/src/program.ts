/** Finds the program `tidings`, which npm has installed as the package for this platform. */

import { existsSync, statSync } from "node:fs";
import { createRequire } from "node:module";
import { delimiter, isAbsolute, join } from "node:path";
import { UnavailableError } from "./errors.js";

/** Returns the path of the program `tidings`: `TIDINGS_BIN`, or else the packaged one, or else the one on `PATH`. */
export function findProgram(): string {
  try {
    return process.env.TIDINGS_BIN || packagedProgram();
  } catch (error) {
    const found = (process.env.PATH ?? "")
      .split(delimiter)
      // npm puts this package's launcher on the path, which would miss the program too.
      .filter((directory) => isAbsolute(directory) && !directory.endsWith(join("node_modules", ".bin")))
      .map((directory) => join(directory, "tidings"))
      .find((file) => existsSync(file) && statSync(file).isFile());
    if (!found) throw error;
    return found;
  }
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
