//! The whole public API of each release, as code that is compiled and never run.
//!
//! `generate.py` writes these modules and says what they pin. The older one holds only what the newer one lacks.

#[rustfmt::skip]
mod v7357970;
#[rustfmt::skip]
mod v83fb99f;
