// The package is CommonJS, which ES modules can import too. With a second build for them, a program could have two
// classes Permanent, and `instanceof` would miss one.
//
// Comments cite rules such as W42. All clients follow these, and the repository lists them in
// tests/conformance/clients.md.

export { bulk } from "./processing/bulk.js";
export { Consumer } from "./consumer.js";
export { Permanent, Postpone } from "./inbox/decisions.js";
export type { Handler } from "./processing/handler.js";
export { install } from "./inbox/install.js";
export type { Delivery, Message } from "./inbox/message.js";
export { withDrizzle, withKnex, withKysely, withPrisma, withTypeOrm } from "./processing/orms.js";
export type { Outcome } from "./processing/processor.js";
export { stopOnSignal } from "./processing/signals.js";
