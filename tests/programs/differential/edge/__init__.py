"""Compares the features of a front door with Traefik and Envoy."""
