//! Places an order exactly once, however often the program is run for it, and whichever answers are lost.
//!
//! ```text
//! kvstore put stock/book 10
//! cargo run --example order -- localhost:8081,localhost:8082,localhost:8083 book order-17
//! ```
//!
//! The order's receipt is written in the same transaction as the stock, and only if it is absent. It is never changed,
//! so it decides the outcome for every attempt, even for one that still waits in a frozen node.

use std::process::ExitCode;

use kvstore_client::{Client, Condition, Error, Item, Row};

const PLACED: &str = "placed";
const CANCELLED: &str = "cancelled";
const ATTEMPTS_MAX: usize = 10;

/// Returns true if the order is placed, and false if the product was sold out.
///
/// After [`Error::UnknownOutcome`], call it again with the same id. Any other error means that this call wrote nothing.
async fn place_order(kv: &Client, product: &str, order_id: &str) -> Result<bool, Error> {
    let mut unknown = None;
    for _ in 0..ATTEMPTS_MAX {
        match attempt(kv, product, order_id).await {
            Ok(is_placed) => return Ok(is_placed),
            Err(error @ Error::UnknownOutcome { .. }) => unknown = Some(error),
            // That this attempt has written nothing says nothing about an earlier one.
            Err(error) => return Err(unknown.unwrap_or(error)),
        }
    }
    Err(unknown.expect("each attempt has ended as unknown"))
}

async fn attempt(kv: &Client, product: &str, order_id: &str) -> Result<bool, Error> {
    let receipt = format!("purchases/{order_id}");
    let items =
        [Item::put(&receipt, PLACED).condition(Condition::Absent), Item::incr(format!("stock/{product}"), -1).min(0)];
    let failed_items = match kv.transaction(items).await {
        Ok(_) => return Ok(true),
        Err(Error::ConditionFailed { items, .. }) => items,
        Err(error) => return Err(error),
    };
    // An earlier attempt may have taken the last piece, so the receipt counts before the stock.
    if let Some(row) = failed_items.into_iter().filter_map(|item| item.row).find(|row| row.key == receipt) {
        return Ok(is_placed(&row));
    }
    // Without a receipt, a late attempt could still place the order once the product is back in stock.
    match kv.put(&receipt, CANCELLED).condition(Condition::Absent).await {
        Ok(_) => Ok(false),
        Err(Error::ConditionFailed { .. }) => Ok(kv.get(&receipt).await?.as_ref().is_some_and(is_placed)),
        Err(error) => Err(error),
    }
}

fn is_placed(receipt: &Row) -> bool {
    receipt.value == PLACED.as_bytes()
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
