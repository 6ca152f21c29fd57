//! The gateway's demo and benchmarks: `evergate demo` and `evergate bench`.

pub mod bench;
pub mod demo;

#[cfg(test)]
mod tests {
    use super::{bench, demo};
    use clap::Args;

    #[test]
    fn command_lines_are_as_clap_wants_them() {
        for add_to in [bench::Args::augment_args, demo::Args::augment_args] {
            add_to(clap::Command::new("evergate")).debug_assert();
        }
    }
}
