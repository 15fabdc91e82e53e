//! Claims: the unique rows that remember message ids. This repeats the common cases of
//! `sql/claims`. The other layers only see `store`.

mod filter;
mod new;
mod packed;
mod ring;
mod run_names;
pub mod store;
