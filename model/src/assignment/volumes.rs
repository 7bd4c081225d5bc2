//! Computes the storage in an assignment.
