//! The drills' own checks can fail, and pass where they should.

mod planted;
mod selfcheck;
