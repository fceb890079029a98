//! Applies a template to a node in memory that is thrown away, so that all the checks of a node are made before the real one is
//! changed.

use tokio::runtime::Builder;
use tracing::subscriber::{NoSubscriber, set_default};

use watertable_sdk::{Client, Network, Provider};
use watertable_template::{Table, Wanted};

use super::{
    cluster::Cluster,
    plan::{self, Options, Stop},
};
use crate::{
    cli::{Error, global::PATIENCE, node::serve, sdk::REGION},
    config::Config,
};

pub(super) async fn run(wanted: &Wanted, options: Options) -> Result<(), Stop> {
    let mut copy =
        Wanted { tables: wanted.tables.clone(), triggers: wanted.triggers.clone(), ..Wanted::default() };
    for trigger in &copy.triggers {
        let destination = trigger.settings["DestinationConfig"]["OnFailure"]["Destination"].as_str();
        let failures = destination
            .and_then(|it| it.strip_prefix("table:").or_else(|| Some(it.split_once(":table/")?.1)));
        // Whether tables outside the template exist, and whether a table has a stream already, shows at the real node.
        for name in failures.into_iter().chain([&*trigger.table]) {
            if copy.tables.iter().all(|table| table.name != name) {
                copy.tables.push(Table::with_keys(
                    name,
                    trigger.line,
                    &[("TriggerId", "S"), ("FailureId", "S")],
                ));
            }
        }
        for table in copy
            .tables
            .iter_mut()
            .filter(|it| it.name == trigger.table && it.create.get("StreamSpecification").is_none())
        {
            table.create["StreamSpecification"] =
                serde_json::json!({ "StreamEnabled": true, "StreamViewType": "NEW_AND_OLD_IMAGES" });
        }
    }
    // The node has threads of its own, on which nothing is logged.
    let (done, result) = tokio::sync::oneshot::channel();
    let rehearse = move || {
        let (_silent, mut builder) = (set_default(NoSubscriber::new()), Builder::new_multi_thread());
        builder
            .worker_threads(1)
            .enable_all()
            .on_thread_start(|| std::mem::forget(set_default(NoSubscriber::new())));
        let runtime = builder.build().map_err(|error| Stop::Other(Error::Node(error.to_string())));
        drop(done.send(runtime.and_then(|runtime| runtime.block_on(rehearse(&copy, &options)))));
    };
    let failed = |why: String| Stop::Other(Error::Node(format!("the template could not be checked: {why}")));
    std::thread::Builder::new()
        .name("rehearsal".to_owned())
        .spawn(rehearse)
        .map_err(|error| failed(error.to_string()))?;
    result.await.map_err(|error| failed(error.to_string()))?
}

async fn rehearse(wanted: &Wanted, options: &Options) -> Result<(), Stop> {
    // Its tables stay empty, so it calls no function.
    let function_endpoint = Some("http://functions.invalid".to_owned());
    let config =
        Config { memory: true, listen: "127.0.0.1:0".to_owned(), function_endpoint, ..Config::default() };
    let node = serve::start(&config).await.map_err(Stop::Other)?;
    node.ready().await;
    let client = Client::new(
        Network::direct(None),
        &[node.address().to_owned()],
        Some(Provider::fixed(None)),
        REGION.to_owned(),
        PATIENCE,
    );
    let cluster = Cluster(client.map_err(|why| Stop::Other(Error::Node(why)))?);
    let applied = async {
        for step in plan::make(&cluster, wanted, options).await?.steps.iter().filter(|step| !step.is_record())
        {
            step.execute(&cluster).await.map_err(|fault| step.stop(fault))?;
        }
        Ok(())
    };
    let applied = applied.await;
    node.halt().await;
    applied
}
