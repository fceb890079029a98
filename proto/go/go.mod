module watertable

go 1.19
