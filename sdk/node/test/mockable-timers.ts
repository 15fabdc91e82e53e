// The package keeps the timers that it finds as it loads. Import this before it, and a mock of setTimeout reaches them.

import timers from "node:timers";

Object.assign(timers, { setTimeout: (...args: Parameters<typeof setTimeout>) => setTimeout(...args) });
