//! Places an order exactly once, however often the program is run for it within a day, and whichever answers are lost.
//!
//! ```text
//! kvstore put stock/book 10
//! cargo run --example order -- localhost:8081,localhost:8082,localhost:8083 book order-17
//! ```
//!
//! The order's id is the idempotency key, so every attempt gets the first one's answer.

use std::process::ExitCode;

use kvstore_client::{Client, Error, Item};

/// Returns true if the order is placed, and false if the product was sold out.
///
/// After [`Error::UnknownOutcome`], call it again with the same id. Any other error means that this call wrote nothing.
async fn place_order(kv: &Client, product: &str, order_id: &str) -> Result<bool, Error> {
    let items =
        [Item::incr(format!("stock/{product}"), -1).min(0), Item::put(format!("purchases/{order_id}"), product)];
    match kv.transaction_with_key(order_id, items).await {
        Ok(_) => Ok(true),
        Err(Error::ConditionFailed { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode, Error> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [nodes, product, order_id] = &arguments[..] else {
        eprintln!("usage: order NODE,NODE,.. PRODUCT ORDER_ID");
        return Ok(ExitCode::from(2));
    };
    let kv = Client::new(nodes.split(','))?;
    let is_placed = place_order(&kv, product, order_id).await?;
    println!("{}", if is_placed { "placed" } else { "sold out" });
    Ok(ExitCode::SUCCESS)
}
