# The cells of the tables of `compare`. The input is the list of a row's runs, of all stores and rounds.

def median: sort | if length == 0 then null else (.[(length - 1) / 2 | floor] + .[length / 2 | floor]) / 2 end;
# Has no output if no run has the figure.
def median_of(figure): map(figure | values) | median | values;
def decimals($scale): . * $scale | round / $scale;
def short: if . < 10000 then "\(round)" else "\(. / 1000 | round)k" end;
# A line without any figure is left out.
def line($row): select(any) | "| \([$row, .[]] | join(" | ")) |";

def runs($name): map(select(.name == $name));
def present($name): select(runs($name) != []) | $name;

# Two cells: the median and the range of the rounds' ratios. `best` picks one of the rivals, which are sorted by their medians.
def ratio($name; rivals; figure; best):
  [(runs($name) | map(figure)), ([runs(present(rivals)) | map(figure)] | sort_by(median) | best)]
  | if any(length == 0) then null, null else
      transpose | map(.[0] / .[1] | decimals(100)) | (median | decimals(100)), "\(min) to \(max)"
    end;

def throughput_ratio($name): ratio($name; "redis", "valkey"; .throughput_per_s; last);
def latency_ratio($quantile; $kind): ratio("ramkeep"; "redis", "valkey"; .latency_us[$kind][$quantile]; first);

# Three cells for reads, and three for writes.
def latencies: map(.latency_us.read), map(.latency_us.write) | map(.p50), map(.p99), map(.p999) | median | round;

def client_cpu: map(.cpu.bench.us_per_operation) | median | round;

def median_by(figure): sort_by(figure) | .[length / 2 | floor];

# One sweep from the rounds of a store, as long as the median one. At each rate, reads and writes each come from the round
# with their median p99. So a disturbance of one round is in no point.
def median_sweep:
  . as $rounds | median_by(.sweep | length) | .sweep |= [keys[] as $at
    | [$rounds[].sweep[$at] | values] as $steps
    | $steps | median_by(.throughput_per_s)
    | .raw.measured.latencies[0] = ($steps | median_by(.latency_us.read.p99).raw.measured.latencies[0])
    | .raw.measured.latencies[1] = ($steps | median_by(.latency_us.write.p99).raw.measured.latencies[1])];
