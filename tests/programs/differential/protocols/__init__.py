"""The protocols that both ends speak."""
