//! Tests of gRPC's health checks: those that ferry answers, and those that it makes.

mod endpoints;
mod service;
