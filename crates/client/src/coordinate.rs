//! The API for network coordinates, which estimate the round-trip time between nodes.
//!
//! Source: Consul 2.1 documentation, "Coordinates API" and "Network coordinates".

use tribune_api::coordinate::{Coordinate, CoordinateEntry, DatacenterMap};

use crate::call::{Call, Read, Transport, list};

/// The API for network coordinates, which [`crate::Client::coordinate`] returns.
#[derive(Debug)]
pub struct Coordinates<'a>(pub(crate) &'a Transport);

impl Coordinates<'_> {
    /// Lists the coordinates of the nodes in the datacenter.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let points = client.coordinate().nodes().await?.into_iter().flat_map(|node| node.coord);
    /// # Ok(()) }
    /// ```
    pub fn nodes(&self) -> Read<Vec<CoordinateEntry>> {
        Read::new(self.0, Call::new("GET", "/v1/coordinate/nodes", ""), list)
    }

    /// Lists the coordinates of the servers in every datacenter.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let datacenters = client.coordinate().datacenters().await?;
    /// # Ok(()) }
    /// ```
    pub fn datacenters(&self) -> Read<Vec<DatacenterMap>> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/coordinate/datacenters", ""),
            list,
        )
    }
}

/// Estimates the round-trip time between two coordinates, in seconds. Returns `None` if they have
/// different numbers of dimensions, or if the result is not finite.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let nodes = client.coordinate().nodes().await?;
/// let points: Vec<_> = nodes.into_iter().flat_map(|node| node.coord).collect();
/// let seconds = coordinate::round_trip_s(&points[0], &points[1]);
/// # Ok(()) }
/// ```
pub fn round_trip_s(from: &Coordinate, to: &Coordinate) -> Option<f64> {
    if from.vec.len() != to.vec.len() {
        return None;
    }
    // The estimate is the Euclidean distance plus each node's height (the latency of its own link)
    // and adjustment (a correction from its recent measurements).
    let squares = from.vec.iter().zip(&to.vec).map(|(a, b)| (a - b) * (a - b));
    let unadjusted = squares.sum::<f64>().sqrt() + from.height + to.height;
    let adjusted = unadjusted + from.adjustment + to.adjustment;
    let seconds = if adjusted > 0.0 { adjusted } else { unadjusted };
    seconds.is_finite().then_some(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_is_the_distance_plus_both_heights() {
        let at = |x: f64, y: f64| Coordinate {
            vec: vec![x, y],
            height: 0.001,
            ..Coordinate::default()
        };
        let near = |a: Option<f64>, b: f64| a.is_some_and(|a| (a - b).abs() < 1e-9);
        assert!(near(round_trip_s(&at(0.0, 0.0), &at(0.003, 0.004)), 0.007));
        let adjusted = |by: f64| Coordinate {
            adjustment: by,
            ..at(0.0, 0.0)
        };
        assert!(near(
            round_trip_s(&adjusted(-0.001), &at(0.003, 0.004)),
            0.006
        ));
        // An adjustment that would make it negative does not count.
        assert!(near(
            round_trip_s(&adjusted(-1.0), &at(0.003, 0.004)),
            0.007
        ));
        assert_eq!(round_trip_s(&at(1e308, 0.0), &at(0.0, 0.0)), None);
        assert_eq!(round_trip_s(&Coordinate::default(), &at(0.0, 0.0)), None);
    }
}
