"""The parts of a node that exist only in a real process, and not in the simulator."""
