//! The load of the server's `benches/compare/client_rush.py`. It prints how many gets were answered in time.

use std::time::Duration;

use kvstore_client::{Client, Error};
use tokio::time::{Instant, sleep_until, timeout};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let numbers: Vec<u32> = std::env::args().skip(2).map(|word| word.parse()).collect::<Result<_, _>>()?;
    let [keys, rate, deadline_ms, warmup_s, seconds] = numbers[..] else {
        return Err("usage: rush NODE KEYS RATE DEADLINE_MS WARMUP_S SECONDS".into());
    };
    let kv = Client::new(std::env::args().nth(1))?;
    let started_at = Instant::now();
    let mut calls = Vec::new();
    for number in 0..rate * (warmup_s + seconds) {
        sleep_until(started_at + Duration::from_secs(number.into()) / rate).await;
        let call = tokio::spawn(is_answered(kv.clone(), keys, Duration::from_millis(deadline_ms.into())));
        calls.extend((number >= rate * warmup_s).then_some(call));
    }
    let mut answered = 0;
    for call in calls {
        answered += u32::from(call.await??);
    }
    println!("{answered}");
    Ok(())
}

async fn is_answered(kv: Client, keys: u32, deadline: Duration) -> Result<bool, Error> {
    match timeout(deadline, kv.get(format!("k{}", fastrand::u32(..keys)))).await {
        Ok(Ok(Some(_))) => Ok(true),
        Ok(Ok(None)) => Err(Error::decode("a key is missing")),
        Ok(Err(Error::Unavailable { .. })) | Err(_) => Ok(false),
        Ok(Err(error)) => Err(error),
    }
}
