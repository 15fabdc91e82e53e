//! The rules for messages. These tests also run without the extension, in `make quick`, and on the general path.

mod faults;
mod order;
mod retention;
mod stored;
mod streams;
