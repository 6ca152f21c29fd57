//! The chart, the controller, and members that run as pods do.

mod chart;
mod controller;
mod pods;
