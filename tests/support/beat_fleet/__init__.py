"""Three workers with `--beat` on one database, to which faults can be done."""
