"""Recalls, quarantines, suspect reports and the cold chain."""
