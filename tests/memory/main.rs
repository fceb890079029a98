//! No request takes more than ten times its size in memory, or 64 MiB if that is more.
//!
//! An allocator counts the bytes of the whole process, in which two nodes run. So a request is measured from the socket to
//! the partition, also when it is forwarded. That needs a test binary of its own, with one test at a time.
//!
//! `WATERTABLE_SEED=7 WATERTABLE_ROUNDS=20 cargo test --test memory -- --nocapture` tries other requests, for longer.

mod counting;
mod nodes;
mod requests;
mod texts;

use counting::Peak;
use parking_lot::Mutex;
use watertable::{
    access::Policy,
    delivery::Filter,
    expression::{self, Kind},
    model::AttributeValue,
    partiql,
};

static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let value = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let value = (value ^ (value >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        ((value ^ (value >> 31)) % end as u64) as usize
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

/// The generator, and the number of rounds.
#[expect(clippy::disallowed_methods, reason = "the variables choose what a test tries")]
fn settings() -> (Random, u64) {
    let setting = |name| std::env::var(name).map_or(1, |text| text.parse().expect("a number"));
    println!("WATERTABLE_SEED={}", setting("WATERTABLE_SEED"));
    (Random(setting("WATERTABLE_SEED")), setting("WATERTABLE_ROUNDS"))
}

fn is_within_bound(request_bytes: usize, taken: usize) -> bool {
    taken <= (10 * request_bytes).max(64 << 20)
}

#[test]
fn requests_stay_within_the_bound() {
    let _alone = ONE_AT_A_TIME.lock();
    let (mut random, rounds) = settings();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let nodes = nodes::Nodes::start().await;
        let mut failed = Vec::new();
        for (name, make) in (0..rounds).flat_map(|_| requests::ALL) {
            let request = make(&mut random);
            let (bytes, peak) = (request.body.len(), Peak::begin());
            let answer = nodes.send(request).await;
            let line = format!("{name}: {bytes} bytes took {} MiB: {answer:.150}", peak.bytes() >> 20);
            println!("{line}");
            let is_misread =
                ["Internal", "Unimplemented", "UnknownOperation"].iter().any(|it| answer.contains(it));
            failed.extend((is_misread || !is_within_bound(bytes, peak.bytes())).then_some(line));
        }
        assert!(failed.is_empty(), "{failed:#?}");
    });
}

#[test]
fn parsers_of_texts_stay_within_the_bound() {
    let _alone = ONE_AT_A_TIME.lock();
    let (mut random, rounds) = settings();
    // `copies`: how many such texts one request may have, which are all kept.
    let check = |text: &str, copies: usize, parse: &dyn Fn(&str) -> bool| {
        let peak = Peak::begin();
        let is_valid = parse(text);
        let taken = peak.bytes();
        assert!(is_within_bound(copies * text.len(), copies * taken), "{taken} bytes for {text}");
        usize::from(is_valid)
    };
    let mut valid = [0; 5];
    for _ in 0..20 * rounds {
        let condition = texts::condition(&mut random, ":v", 4096);
        valid[0] += check(&condition, 100, &|text| expression::parse(Kind::Condition, text).is_ok());
        valid[1] +=
            check(&texts::update(&mut random), 100, &|text| expression::parse(Kind::Update, text).is_ok());
        let statement =
            format!("SELECT * FROM t WHERE {}", texts::condition(&mut random, "{'a':[{'a':1}]}", 8000));
        valid[2] += check(&statement, 25, &|text| partiql::parse(text, Vec::<AttributeValue>::new()).is_ok());
        valid[3] +=
            check(&texts::pattern(&mut random), 10, &|text| Filter::parse(&[text.to_owned()]).is_ok());
        valid[4] += check(&texts::policy(&mut random), 1, &|text| text.parse::<Policy>().is_ok());
    }
    assert!(valid.iter().all(|count| *count > 0), "each parser took some of its texts: {valid:?}");
}
