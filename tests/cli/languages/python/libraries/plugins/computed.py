NAME = "computed"
