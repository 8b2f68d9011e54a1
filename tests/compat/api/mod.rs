//! The whole public API of each release, as code that is compiled and never run.
//!
//! `generate.py` writes these modules and says what they pin. Each has only what no earlier release has.

#[rustfmt::skip]
mod v21807131;
#[rustfmt::skip]
mod v3a7e3a6e;
#[rustfmt::skip]
mod v5689e8a9;
#[rustfmt::skip]
mod v59b5133e;
#[rustfmt::skip]
mod v7357970;
#[rustfmt::skip]
mod v83fb99f;
#[rustfmt::skip]
mod v89180315;
#[rustfmt::skip]
mod v8c987c8d;
#[rustfmt::skip]
mod va67c2e1e;
#[rustfmt::skip]
mod vced2c9d2;
