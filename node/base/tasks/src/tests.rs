//! Each test runs again in a supervised process of its own.

use crate::{Task, contain, contain_future, contained_panics, supervise};
use std::{
    env,
    os::unix::process::ExitStatusExt,
    process::{self, Command, Output},
    thread,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

const CHILD: &str = "EVERGATE_SUPERVISED_TEST";
const SIGABRT: i32 = 6;

fn supervised(work: impl Future) -> Output {
    if env::var_os(CHILD).is_some() {
        supervise(|text| eprintln!("{text}"));
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.unwrap().block_on(work);
        process::exit(0);
    }
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"ulimit -c 0; exec "$0" --nocapture --exact "$1""#]);
    shell
        .arg(env::current_exe().unwrap())
        .arg(thread::current().name().unwrap());
    shell.env(CHILD, "1").output().unwrap()
}

fn last_words(output: Output) -> String {
    assert_eq!(output.status.signal(), Some(SIGABRT), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_panic_of_an_essential_task_ends_the_process_before_any_destructor() {
    struct Filter;
    impl Drop for Filter {
        fn drop(&mut self) {
            eprintln!("removed");
        }
    }
    let work = async {
        let _filter = Filter;
        contain("datagram", || panic!("first"));
        panic!("second");
    };
    let said = last_words(supervised(async {
        Task::essential("keeper").spawn(work).await
    }));
    assert!(
        said.contains("task \"keeper\"") && !said.contains("removed"),
        "{said}"
    );
}

#[test]
fn so_does_the_early_return_of_a_thread() {
    let task = Task::essential("reader").lasting_until(|| false);
    let said = last_words(supervised(async {
        task.spawn_thread(|| ()).unwrap().join()
    }));
    assert!(said.contains("too early"), "{said}");
}

#[test]
fn and_that_of_a_task_unless_it_was_stopped() {
    let said = last_words(supervised(async {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        tasks.close();
        Task::essential("stopped").spawn_until(&tasks, &stop, std::future::pending::<()>());
        stop.cancel();
        tasks.wait().await;
        Task::essential("returned").spawn_until(&tasks, &CancellationToken::new(), async {});
        tasks.wait().await;
    }));
    assert!(said.contains("task \"returned\""), "{said}");
}

#[test]
fn other_panics_are_only_remembered() {
    let output = supervised(async {
        assert!(
            Task::contained("call")
                .spawn(async { panic!() })
                .await
                .is_err()
        );
        assert!(contain_future("call", async { panic!() }).await.is_none());
        assert!(tokio::spawn(async { panic!() }).await.is_err());
        let counts = Vec::from_iter(contained_panics().iter().map(|p| (p.name, p.count)));
        assert_eq!(counts, [("a library's task", 1), ("call", 2)]);
    });
    assert!(output.status.success(), "{output:?}");
}
