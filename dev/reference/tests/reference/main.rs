//! Tests against a real Prometheus and Alertmanager.

mod cluster;
mod jobs;
mod old_data;
