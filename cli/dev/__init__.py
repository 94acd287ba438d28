"""Commands for test networks, simulations, benchmarks and demos."""
