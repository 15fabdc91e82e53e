// Only this file names members of @prisma/client that its manual leaves out. Only an error has them, so no check at the
// start can find them. Without them, a handler's deadlock would use an attempt, like any other failure.

/** The path from Prisma's error to its cause, which is the error of the driver's adapter. */
export const PRISMA_CAUSE = ["meta", "driverAdapterError"];

/** The member with the SQLSTATE. `code` has Prisma's own. */
export const PRISMA_SQLSTATE = "originalCode";
