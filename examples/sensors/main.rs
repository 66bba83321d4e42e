//! A second data model on the push-down of the stores. Start `undb dev`, then:
//!
//! ```text
//! cargo run --example sensors [ENDPOINT [TABLE]]
//! ```

mod model;

use undb_sdk::{Client, Options};

#[tokio::main]
async fn main() -> model::Result<()> {
    let mut args = std::env::args().skip(1);
    let endpoint = args.next().unwrap_or_else(|| "127.0.0.1:7380".into());
    let client = Client::connect(Options::new([endpoint])).await?;
    let table = client.table(args.next().unwrap_or_else(|| "default".into())).await?;
    print!("{}", model::tour(&table).await?);
    Ok(())
}
