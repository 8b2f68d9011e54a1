//! The public status codes and parse errors.

pub use crate::compat::http::{Reject, Status};
