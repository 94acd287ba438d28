"""Patients' apps, which connect through SMART App Launch and read under a consent."""
