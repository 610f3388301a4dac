// Compiles only if the adapters fit the types of the packages that they are made for.

import type { ResumableStreamContext } from "resumable-stream";
import { Server } from "socket.io";
import { connect } from "tidings";
import { createResumableStreamContext } from "tidings/resumable-stream";
import { createAdapter } from "tidings/socket.io";

new Server().adapter(createAdapter(await connect()));
export const context: ResumableStreamContext = createResumableStreamContext({ waitUntil: null });
