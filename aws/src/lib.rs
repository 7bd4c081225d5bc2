//! The EC2-compatible endpoint.
