//! The controller that runs beside a member in its pod.
