//! The released names of `http` that have since changed.

pub(crate) mod in_client {
    pub use crate::http::client::{ParsedResponse as Got, ResponseParser as Answers};
}

pub(crate) mod in_parser {
    pub use crate::http::parser::BodyLimitFn as JudgeHead;
}

pub(crate) mod in_response {
    pub use crate::http::response::ContentType as Kind;
}
