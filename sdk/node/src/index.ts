// The package is CommonJS, which ES modules can import too. A second build would have a second class Permanent.

export { Consumer } from "./consumer.js";
export { Permanent, Postpone } from "./errors.js";
export type { Handler } from "./handler.js";
export { install } from "./install.js";
export type { Delivery, Message } from "./message.js";
export { withDrizzle, withKnex, withKysely, withPrisma, withTypeOrm } from "./orms.js";
export type { Policy } from "./policy.js";
export type { Outcome } from "./processor.js";
export { stopOnSignal } from "./signals.js";
