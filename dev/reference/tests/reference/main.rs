//! Tests against a real Prometheus and Alertmanager.

mod cluster;
