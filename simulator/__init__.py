"""Runs whole networks of production nodes in one thread, on a virtual clock, network and disk.

`simulator.simulation.Simulation` is the entry point. See docs/internals/simulator.md.
"""
