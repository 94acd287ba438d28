"""Signs in staff and patients' apps."""
