//! Runs machines against the model, over a network that delays, throttles and loses.

use std::collections::BTreeMap;

use super::model::{Model, Random};
use crate::{
    Compared, Comparison, Error, Follower, Promotion, Proof, Report,
    machine::{Failure, Machine, Now, Poll, Request, Response, Ticket},
    progress::Entry,
};

pub(super) const STEP_MS: u64 = 50;

pub(super) enum Program {
    Follower(Box<Follower>),
    Promotion(Box<Promotion>),
    Comparison(Box<Comparison>),
}

#[derive(Debug)]
pub(super) enum Outcome {
    Proved(Proof),
    Compared(Compared),
    Failed(Error),
}

struct Process {
    program: Program,
    paused_until_ms: u64,
}

enum Message {
    /// `is_lost`: its process has been told that it has failed.
    Request {
        request: Request,
        is_lost: bool,
    },
    Response(Result<Response, Failure>),
}

pub(super) struct World {
    pub model: Model,
    pub random: Random,
    /// How many requests of a hundred fail.
    pub failing_percent: u64,
    processes: BTreeMap<u64, Process>,
    pub outcomes: BTreeMap<u64, Outcome>,
    /// By their times, and in the order in which they were sent.
    messages: BTreeMap<(u64, u64), (u64, Ticket, Message)>,
    count: u64,
    /// How many pages of records were asked for, and how many of shards.
    pub pages: u64,
    pub listings: u64,
}

fn polled<M: Machine>(
    machine: &mut M,
    now: Now,
    outcome: fn(M::Output) -> Outcome,
) -> Result<Vec<(Ticket, Request)>, Outcome> {
    match machine.poll(now) {
        Poll::Send(requests) => Ok(requests),
        Poll::Done(result) => Err(result.map_or_else(Outcome::Failed, outcome)),
    }
}

impl World {
    pub(super) fn new(seed: u64, is_confirming: bool) -> Self {
        Self {
            model: Model::new(1_000_000_000, is_confirming),
            random: Random(seed),
            failing_percent: 0,
            processes: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            messages: BTreeMap::new(),
            count: 0,
            pages: 0,
            listings: 0,
        }
    }

    pub(super) fn start(&mut self, program: Program) -> u64 {
        self.count += 1;
        self.processes.insert(self.count, Process { program, paused_until_ms: 0 });
        self.count
    }

    /// Its requests may still arrive.
    pub(super) fn kill(&mut self, process: u64) {
        self.processes.remove(&process);
    }

    pub(super) fn pause(&mut self, process: u64, ms: u64) {
        self.processes.entry(process).and_modify(|process| process.paused_until_ms = self.model.now_ms + ms);
    }

    pub(super) fn report(&self) -> Report {
        let Some((Entry::Lease(report), _)) = self.model.entries.get("lease") else {
            return Report::default();
        };
        report.clone()
    }

    fn post(&mut self, delay_ms: u64, process: u64, ticket: Ticket, message: Message) {
        self.count += 1;
        self.messages.insert((self.model.now_ms + delay_ms, self.count), (process, ticket, message));
    }

    fn send(&mut self, process: u64, ticket: Ticket, request: Request) {
        self.pages += u64::from(matches!(request, Request::GetRecords { .. }));
        self.listings += u64::from(matches!(request, Request::ListShards { .. }));
        let delay_ms = self.random.below(2) * STEP_MS;
        if !self.random.percent(self.failing_percent) {
            return self.post(delay_ms, process, ticket, Message::Request { request, is_lost: false });
        }
        self.post(
            delay_ms,
            process,
            ticket.clone(),
            Message::Response(Err(Failure::Transient("it has failed".to_owned()))),
        );
        // It was throttled, or else it arrives after all, even much later.
        if self.random.percent(30) {
            let delay_ms = self.random.below(100).pow(2) * 2;
            self.post(delay_ms, process, ticket, Message::Request { request, is_lost: true });
        }
    }

    /// Lets time pass by one step.
    pub(super) fn step(&mut self) {
        self.model.now_ms += STEP_MS;
        let ms = self.model.now_ms;
        let now = Now { monotonic_ms: ms - 1_000_000_000, source_ms: ms, destination_ms: ms };
        while let Some(entry) = self.messages.first_entry().filter(|entry| entry.key().0 <= ms) {
            match entry.remove() {
                (process, ticket, Message::Request { request, is_lost }) => {
                    let response = self.model.execute(request, &mut self.random);
                    if !is_lost {
                        let delay_ms = self.random.below(2) * STEP_MS;
                        self.post(delay_ms, process, ticket, Message::Response(response));
                    }
                }
                (id, ticket, Message::Response(response)) => match self.processes.get_mut(&id) {
                    Some(Process { paused_until_ms, .. }) if *paused_until_ms > ms => {
                        let delay_ms = *paused_until_ms - ms;
                        self.post(delay_ms, id, ticket, Message::Response(response));
                    }
                    Some(Process { program: Program::Follower(it), .. }) => {
                        it.on_response(ticket, response, now)
                    }
                    Some(Process { program: Program::Promotion(it), .. }) => {
                        it.on_response(ticket, response, now)
                    }
                    Some(Process { program: Program::Comparison(it), .. }) => {
                        it.on_response(ticket, response, now)
                    }
                    None => {}
                },
            }
        }
        for id in self
            .processes
            .iter()
            .filter(|(_, it)| it.paused_until_ms <= ms)
            .map(|(id, _)| *id)
            .collect::<Vec<_>>()
        {
            let result = match &mut self.processes.get_mut(&id).unwrap().program {
                Program::Follower(it) => polled(&mut **it, now, |never| match never {}),
                Program::Promotion(it) => polled(&mut **it, now, Outcome::Proved),
                Program::Comparison(it) => polled(&mut **it, now, Outcome::Compared),
            };
            match result {
                Ok(requests) => {
                    requests.into_iter().for_each(|(ticket, request)| self.send(id, ticket, request))
                }
                Err(outcome) => {
                    self.kill(id);
                    self.outcomes.insert(id, outcome);
                }
            }
        }
    }

    pub(super) fn run(&mut self, ms: u64) {
        (0..ms / STEP_MS).for_each(|_| self.step());
    }

    /// Runs until a process has ended, for at most `ms`. `meanwhile` comes before each step.
    pub(super) fn finish(
        &mut self,
        process: u64,
        ms: u64,
        mut meanwhile: impl FnMut(&mut Self),
    ) -> Option<Outcome> {
        for _ in 0..ms / STEP_MS {
            meanwhile(self);
            self.step();
            if let Some(outcome) = self.outcomes.remove(&process) {
                return Some(outcome);
            }
        }
        None
    }
}
