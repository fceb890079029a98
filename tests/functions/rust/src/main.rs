//! The handler of `test_faults.py` on AWS's runtime for Rust.

use std::{fs::OpenOptions, io::Write, path::Path};

use lambda_runtime::{Error, LambdaEvent, service_fn};
use serde_json::Value;

async fn verify(event: LambdaEvent<Value>) -> Result<(), Error> {
    let mut seen = OpenOptions::new().create(true).append(true).open("seen")?;
    for record in event.payload["Records"].as_array().ok_or("no records")? {
        let item = &record["dynamodb"]["NewImage"];
        let id = item["id"]["S"].as_str().ok_or("no id")?;
        let n = item["n"]["N"].as_str().ok_or("poison")?;
        seen.write_all(format!("{id} {n} {}\n", std::process::id()).as_bytes())?;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    if Path::new("broken").exists() {
        return Err("this version is broken".into());
    }
    lambda_runtime::run(service_fn(verify)).await
}
