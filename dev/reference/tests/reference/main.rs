//! Tests against a real Prometheus and Alertmanager.

mod cluster;
mod old_data;
