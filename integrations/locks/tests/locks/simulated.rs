//! The service is linearizable under faults, and the simulator finds three classic mistakes in it.

use std::env;
use std::process::Command;
use std::time::Duration;

use quipu_locks::{Answer, Request, Service, State};
use quipu_simulation::sdk::BoxError;
use quipu_simulation::{Model, Process, Simulation};

/// All processes together behave like one state. No lock expires within a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Single(State);

impl Model for Single {
    type Call = Request;
    type Answer = Answer;

    fn apply(&mut self, request: &Request) -> Answer {
        self.0.execute(request.clone())
    }

    fn is_read_only(request: &Request) -> bool {
        matches!(request, Request::Get(_))
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Mistake {
    /// A request is repeated after a timeout.
    AppliedTwice,
    /// A new process has no timer for the locks that it finds, and takes them for expired.
    LostLock,
    /// A read skips the barrier.
    StaleRead,
}

async fn main(process: Process<Single>, mistake: Option<Mistake>) -> Result<(), BoxError> {
    let environment = process.environment();
    let service = Service::start(&process.client(), &environment).await?;
    for (name, lock) in service.local_state().locks.into_iter().filter(|_| mistake == Some(Mistake::LostLock)) {
        service.execute(Request::Expire(name, lock.renewal)).await?;
    }
    let mut token = 0;
    while process.next_step().await {
        let request = match process.below(4) {
            0 => Request::Get("key".into()),
            1 => Request::Put("key".into(), process.below(100).to_string()),
            2 => Request::Acquire("door".into(), format!("p{}", process.number()), 3_600_000),
            _ => Request::Release("door".into(), token),
        };
        let execution = async {
            match (mistake, &request) {
                (Some(Mistake::StaleRead), Request::Get(key)) => Ok(service.local_state().get(key)),
                (Some(Mistake::AppliedTwice), _) => {
                    match environment.clock.timeout(Duration::from_secs(1), service.execute(request.clone())).await {
                        Ok(outcome) => outcome,
                        Err(_) => service.execute(request.clone()).await,
                    }
                }
                _ => service.execute(request.clone()).await,
            }
        };
        if let (Some(answer @ Answer { ok: true, .. }), Request::Acquire(..)) =
            (process.call(request.clone(), execution).await, &request)
        {
            token = answer.token;
        }
    }
    Ok(())
}

#[expect(clippy::print_stdout, reason = "--nocapture shows the story")]
fn is_found(mistake: Mistake) {
    let failure = Simulation::default()
        .seeds(0..100)
        .run(Single::default(), move |process| main(process, Some(mistake)))
        .unwrap_err();
    println!("{failure}");
    assert_eq!(failure.promise, "program-is-linearizable");
    assert!(failure.story.len() <= 20 && failure.directory.join("timeline.html").exists());
    if env::var_os("QUIPU_SCENARIO").is_none() {
        let command = failure
            .replay
            .replace("cargo test --release --", "\"$0\" --nocapture")
            .replace("cargo test --", "\"$0\" --nocapture");
        let replayed = Command::new("sh").args(["-c", &command]).arg(env::current_exe().unwrap()).output().unwrap();
        assert!(String::from_utf8_lossy(&replayed.stdout).contains(&failure.story.join("\n")), "{replayed:?}");
    }
}

#[test]
fn service_is_linearizable_under_the_faults_of_one_seed() {
    Simulation::default().seeds(0..1).run(Single::default(), |process| main(process, None)).unwrap();
}

#[test]
#[ignore = "long: a search"]
fn service_is_linearizable_under_faults() {
    Simulation::default().run(Single::default(), |process| main(process, None)).unwrap();
}

#[test]
#[ignore = "long: a search"]
fn command_that_is_applied_twice_is_found() {
    is_found(Mistake::AppliedTwice);
}

#[test]
#[ignore = "long: a search"]
fn lost_lock_is_found() {
    is_found(Mistake::LostLock);
}

#[test]
#[ignore = "long: a search"]
fn stale_read_is_found() {
    is_found(Mistake::StaleRead);
}

#[test]
fn failure_that_does_not_repeat_is_reported_with_its_first_difference() {
    let failure = Simulation::default().run((), |process| async move {
        process.note(format!("pid {}", std::process::id()));
        panic!("as this test wants")
    });
    let failure = failure.unwrap_err();
    assert!(failure.promise == "program-is-deterministic" && failure.details.contains(": pid "), "{failure}");
}

#[test]
#[ignore = "long: minutes of simulated time"]
fn second_simulation_of_a_test_runs_its_own_program() {
    let simulation = Simulation::default().seeds(0..1).shrink_runs(0);
    simulation.run((), |_| async { Ok(()) }).unwrap();
    let failure = simulation.run((), |_| async { Err("it never starts".into()) }).unwrap_err();
    assert!(failure.promise == "program-recovers" && failure.details.contains("it never starts"), "{failure}");
}

#[test]
#[ignore = "long: minutes of simulated time"]
fn process_that_never_recovers_is_found_beside_healthy_ones() {
    let failure = Simulation::default().shrink_runs(0).run((), |process| async move {
        while process.next_step().await {
            process.call((), async { if process.number() == 2 { Err("stuck") } else { Ok(()) } }).await;
        }
        Ok(())
    });
    assert!(failure.unwrap_err().details.starts_with("process 2 still fails"));
}

#[test]
fn model_without_calls_does_not_pass() {
    let failure = Simulation::default().shrink_runs(0).run(Single::default(), |_| async { Ok(()) });
    assert_eq!(failure.unwrap_err().promise, "program-gets-answers");
}
