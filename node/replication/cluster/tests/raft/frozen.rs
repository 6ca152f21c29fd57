//! The messages of every release.

use evergate_cluster::raft::testing::samples;
use evergate_testkit::frozen::check_samples;

#[test]
fn frozen_samples_are_compatible() {
    check_samples("cluster", &samples()).unwrap();
}
