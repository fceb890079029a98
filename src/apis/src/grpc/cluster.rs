//! The cluster's status, its members and its audit events.

use tonic::{Request, Response};
use watertable_core::{
    catalog::{Assignment, AuditEvent},
    health::{Finding, GroupHealth, Health, ScrubPass, ScrubReport, Severity},
    model::{TableName, id::NodeId},
    planner::{Cause, Obstacle, SplitStep, Step, StepState},
};
use watertable_engine::{
    node::{Inventory, PartitionRecovery, Role, Vitals},
    operations::{access, cluster},
    telemetry::LoadSample,
};
use watertable_wire::rpc::wire::v1::{self, cluster_server};

use super::{
    error::status,
    services::{Reply, Services, caller_of, reply},
};

#[tonic::async_trait]
impl cluster_server::Cluster for Services {
    async fn get_cluster_status(
        &self,
        request: Request<v1::GetClusterStatusRequest>,
    ) -> Reply<v1::GetClusterStatusResponse> {
        let caller = caller_of(&request)?;
        let v1::GetClusterStatusRequest { fresh, counters, summary } = request.into_inner();
        let mut cluster = cluster::status(&caller, fresh, counters).await.map_err(|error| status(&error))?;
        let own = cluster
            .inventories
            .remove(&cluster.node)
            .map(|own| inventory_out(cluster.node, own))
            .unwrap_or_default();
        let others = cluster.inventories.into_iter().map(|(id, inventory)| inventory_out(id, inventory));
        let nodes = cluster.nodes.into_iter().map(|view| v1::NodeStatus {
            node_id: view.node.0,
            address: view.address,
            zone: view.zone,
            alive: view.alive,
            leads: u32::try_from(view.leads).unwrap_or(u32::MAX),
            replicas: u32::try_from(view.replicas).unwrap_or(u32::MAX),
            clock_offset_ms: view.clock_offset_ms,
            counters: cluster.counters.get(&view.node).map(counters_out),
        });
        Ok(Response::new(v1::GetClusterStatusResponse {
            cluster_id: cluster.cluster_id,
            node_id: cluster.node.0,
            catalog_leader: cluster.catalog_leader.map_or(0, |leader| leader.0),
            nodes: nodes.collect(),
            replicas: if summary { Vec::new() } else { own.replicas },
            version: own.version,
            log_plain_bytes: own.log_plain_bytes,
            log_stream_bytes: own.log_stream_bytes,
            others: others.collect(),
            health: Some(health_out(cluster.health, summary)),
            now_ms: caller.now_ms(),
            rotation_awaits: cluster.rotation_awaits.iter().map(|node| node.0).collect(),
        }))
    }

    async fn get_load_history(
        &self,
        request: Request<v1::GetLoadHistoryRequest>,
    ) -> Reply<v1::GetLoadHistoryResponse> {
        let v1::GetLoadHistoryRequest { span_ms, node_id } = *request.get_ref();
        let samples = cluster::load_history(&caller_of(&request)?, span_ms, node_id).await;
        let sample = |LoadSample { at_ms, writes, reads, records, lag, node }| v1::LoadSample {
            at_ms,
            writes,
            reads,
            records,
            lag,
            failed_writes: node.map(|it| it.failed_writes),
            throttled: node.map(|it| it.throttled),
            write_p99_ms: node.and_then(|it| it.write_p99_ms),
            read_p99_ms: node.and_then(|it| it.read_p99_ms),
            cpu_cores: node.and_then(|it| it.cpu_cores),
            memory_bytes: node.and_then(|it| it.memory_bytes),
            disk_free_bytes: node.and_then(|it| it.disk_free_bytes),
        };
        reply(Ok(v1::GetLoadHistoryResponse { samples: samples.into_iter().map(sample).collect() }))
    }

    async fn remove_node(&self, request: Request<v1::RemoveNodeRequest>) -> Reply<v1::RemoveNodeResponse> {
        let removed = cluster::remove_node(&caller_of(&request)?, request.get_ref().node_id).await;
        reply(removed.map(|()| v1::RemoveNodeResponse {}))
    }

    async fn get_plan(&self, request: Request<v1::GetPlanRequest>) -> Reply<v1::GetPlanResponse> {
        reply(cluster::plan(&caller_of(&request)?).await.map(|(plan, tables)| v1::GetPlanResponse {
            done: plan.is_done(),
            paused: plan.is_paused,
            automatic_splits: plan.splits_automatically,
            splits: plan.splits.iter().map(|split| split_out(split, tables.get(&split.group))).collect(),
            deletions: u32::try_from(plan.deletions).unwrap_or(u32::MAX),
            obstacles: plan.obstacles.into_iter().map(obstacle_out).collect(),
            steps: plan.steps.iter().map(|step| step_out(step, tables.get(&step.assignment.group))).collect(),
        }))
    }

    async fn update_planner(
        &self,
        request: Request<v1::UpdatePlannerRequest>,
    ) -> Reply<v1::UpdatePlannerResponse> {
        let (caller, request) = (caller_of(&request)?, request.into_inner());
        let updated = async {
            if let Some(is_on) = request.automatic_splits {
                cluster::set_automatic_splits(&caller, is_on).await?;
            }
            if let Some(is_paused) = request.paused {
                cluster::update_planner(&caller, is_paused).await?;
            }
            Ok(v1::UpdatePlannerResponse {})
        };
        reply(updated.await)
    }

    async fn start_scrub(&self, request: Request<v1::StartScrubRequest>) -> Reply<v1::StartScrubResponse> {
        let started = cluster::start_scrub(&caller_of(&request)?).await;
        reply(started.map(|passes| v1::StartScrubResponse {
            passes: passes.into_iter().map(|(node, number)| (node.0, number)).collect(),
        }))
    }

    async fn get_scrubs(&self, request: Request<v1::GetScrubsRequest>) -> Reply<v1::GetScrubsResponse> {
        let scrubs = cluster::scrubs(&caller_of(&request)?).await;
        reply(
            scrubs.map(|nodes| v1::GetScrubsResponse { nodes: nodes.into_iter().map(scrubs_out).collect() }),
        )
    }

    async fn recover_partition(
        &self,
        request: Request<v1::RecoverPartitionRequest>,
    ) -> Reply<v1::RecoverPartitionResponse> {
        let v1::RecoverPartitionRequest { group_id, confirmed } = *request.get_ref();
        let recovered = cluster::recover_partition(&caller_of(&request)?, group_id.into(), confirmed).await;
        reply(recovered.map(|(PartitionRecovery { partition, survivor, .. }, table)| {
            let (survivor, last_index) = survivor.unzip();
            v1::RecoverPartitionResponse {
                table_name: table.map(|name| name.to_string()).unwrap_or_default(),
                survivor: survivor.map(|node| node.0),
                last_index: last_index.unwrap_or(0),
                lost: partition
                    .holders()
                    .iter()
                    .filter(|node| Some(**node) != survivor)
                    .map(|node| node.0)
                    .collect(),
            }
        }))
    }

    async fn create_invitation(
        &self,
        request: Request<v1::CreateInvitationRequest>,
    ) -> Reply<v1::CreateInvitationResponse> {
        let made = access::invite(&caller_of(&request)?, request.get_ref().valid_ms);
        reply(
            made.map(|(token, expires_ms)| v1::CreateInvitationResponse { token: token.into(), expires_ms }),
        )
    }

    async fn rotate_secret(
        &self,
        request: Request<v1::RotateSecretRequest>,
    ) -> Reply<v1::RotateSecretResponse> {
        reply(access::rotate_secret(&caller_of(&request)?).await.map(|()| v1::RotateSecretResponse {}))
    }

    async fn list_audit_events(
        &self,
        request: Request<v1::ListAuditEventsRequest>,
    ) -> Reply<v1::ListAuditEventsResponse> {
        let events = access::audit_events(&caller_of(&request)?).into_iter().map(event_out).collect();
        reply(Ok(v1::ListAuditEventsResponse { events }))
    }
}

fn state_out(state: StepState) -> String {
    let name = match state {
        StepState::Running => "running",
        StepState::Ready => "ready",
        StepState::Queued => "queued",
    };
    name.to_owned()
}

fn split_out(split: &SplitStep, table: Option<&TableName>) -> v1::PlanSplit {
    let otherwise = if split.is_sealed { "completion" } else { "request" };
    v1::PlanSplit {
        group_id: split.group.0,
        table_name: table.map(ToString::to_string).unwrap_or_default(),
        children: u32::try_from(split.cuts.len() + 1).unwrap_or(u32::MAX),
        reason: split.reason.map_or(otherwise, |reason| reason.name()).to_owned(),
        state: state_out(split.state),
    }
}

fn step_out(step: &Step, table: Option<&TableName>) -> v1::PlanStep {
    let Assignment { group, from, to, reason } = &step.assignment;
    v1::PlanStep {
        group_id: group.0,
        table_name: table.map(ToString::to_string).unwrap_or_default(),
        from: from.iter().map(|node| node.0).collect(),
        to: to.iter().map(|node| node.0).collect(),
        reason: reason.name().to_owned(),
        state: state_out(step.state),
        bytes: step.bytes,
    }
}

fn obstacle_out(Obstacle { node, cause, replicas }: Obstacle) -> v1::PlanObstacle {
    let (cause, in_ms) = match cause {
        Cause::NotLostYet { in_ms } => ("not_lost_yet", in_ms),
        Cause::NeverLost => ("never_lost", 0),
        Cause::NoSpareNode => ("no_spare_node", 0),
        Cause::NoMajority => ("no_majority", 0),
    };
    let replicas = u32::try_from(replicas).unwrap_or(u32::MAX);
    v1::PlanObstacle { node_id: node.0, replicas, cause: cause.to_owned(), in_ms }
}

fn event_out(event: AuditEvent) -> v1::AuditEvent {
    let AuditEvent { at_ms, node, user, source, operation, resource, outcome } = event;
    v1::AuditEvent {
        at_ms,
        node_id: node.0,
        user,
        source,
        operation,
        resource,
        outcome: outcome.name().to_owned(),
    }
}

fn scrubs_out((node, report): (NodeId, Option<ScrubReport>)) -> v1::NodeScrubs {
    let answered = report.is_some();
    let ScrubReport { due_ms, last, running, .. } = report.unwrap_or_default();
    v1::NodeScrubs {
        node_id: node.0,
        answered,
        due_ms,
        last: last.map(pass_out),
        running: running.map(pass_out),
    }
}

fn pass_out(pass: ScrubPass) -> v1::ScrubPass {
    let bad_replicas = pass.bad_replicas.iter();
    v1::ScrubPass {
        number: pass.number,
        began_ms: pass.began_ms,
        ended_ms: pass.ended_ms,
        read_bytes: pass.read_bytes,
        total_bytes: pass.total_bytes,
        partitions: pass.partitions,
        finished_partitions: pass.finished_partitions,
        damaged_files: pass.damaged_files,
        bad_replicas: bad_replicas
            .map(|(group, node)| v1::BadReplica { group_id: group.0, node_id: node.0 })
            .collect(),
        undecided_groups: pass.undecided.iter().map(|group| group.0).collect(),
        unchecked_groups: pass.unchecked.iter().map(|group| group.0).collect(),
    }
}

fn counters_out(vitals: &Vitals) -> v1::NodeCounters {
    v1::NodeCounters {
        writes: vitals.writes,
        writes_rejected: vitals.writes_rejected,
        writes_unavailable: vitals.writes_unavailable,
        writes_unknown: vitals.writes_unknown,
        reads: vitals.reads,
        stream_records: vitals.stream_records,
        log_disk_bytes: vitals.log_bytes,
        items_disk_bytes: vitals.items_bytes,
        stream_lag_entries: vitals.stream_lag_entries,
    }
}

fn inventory_out(node: NodeId, inventory: Inventory) -> v1::Inventory {
    let replicas = inventory.replicas.into_iter().map(|view| v1::ReplicaStatus {
        group_id: view.group.0,
        table_name: view.table.map(|table| table.to_string()).unwrap_or_default(),
        role: role_out(view.role).to_owned(),
        term: view.term,
        last_index: view.last_index,
        applied_index: view.applied_index,
        floor_index: view.floor_index,
        trim_index: view.trim_index,
        leader: view.leader.map_or(0, |leader| leader.0),
    });
    let (log_plain_bytes, log_stream_bytes) = inventory.log_bytes;
    v1::Inventory {
        node_id: node.0,
        replicas: replicas.collect(),
        version: inventory.version,
        log_plain_bytes,
        log_stream_bytes,
    }
}

fn health_out(health: Health, summary: bool) -> v1::Health {
    let finding = |finding: Finding| v1::Finding {
        severity: match finding.severity {
            Severity::Note => v1::Severity::Note,
            Severity::Warning => v1::Severity::Warning,
            Severity::Critical => v1::Severity::Critical,
        }
        .into(),
        text: finding.text,
        advice: finding.advice,
        down_node_id: finding.down.map(|node| node.0),
        consequence: finding.is_consequence,
    };
    let group = |group: GroupHealth| v1::GroupHealth {
        group_id: group.group.0,
        voters: group.voters.iter().map(|node| node.0).collect(),
        alive: group.alive.iter().map(|node| node.0).collect(),
        leader: group.leader.map_or(0, |leader| leader.0),
        writable: group.is_writable(),
        readable: group.is_readable(),
        spare: u32::try_from(group.tolerated_failures()).unwrap_or(u32::MAX),
        behind: group.lagging.iter().map(|node| node.0).collect(),
        level: group.is_converged(),
    };
    v1::Health {
        state: health.state().to_owned(),
        level: health.is_converged,
        findings: health.findings.into_iter().map(finding).collect(),
        groups: health.groups.into_iter().filter(|_| !summary).map(group).collect(),
        unencrypted_node_ids: health.unencrypted.iter().map(|node| node.0).collect(),
    }
}

fn role_out(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Stopped => "stopped",
    }
}
