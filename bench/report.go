package main

import (
	"fmt"
	"html"
	"io"
	"math"
	"os"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
)

// table prints the results of one scenario.
func table(out io.Writer, results []result) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	heading := ""
	var we result
	for _, r := range results {
		if h := r.heading(); h != heading {
			heading, we = h, r
			fmt.Fprintf(w, "\n%s\n", h)
		}
		if r.Error != "" {
			fmt.Fprintf(w, "  %s\tcannot\t\t%s\n", r.Peer, strings.ReplaceAll(r.Error, "\n", "; "))
			continue
		}
		ratio := ""
		if all := we.over(r); len(all) > 0 && we.Peer == ours && r.Peer != ours {
			ratio = fmt.Sprintf("locker / it: %.2f (%.2f to %.2f)", percentile(all, 50), percentile(all, 0), percentile(all, 100))
		}
		spread := ""
		if !math.IsNaN(r.median()) {
			spread = fmt.Sprintf("(%.4g to %.4g)", r.percentile(0), r.percentile(100))
		}
		fmt.Fprintf(w, "  %s\t%s\t%s\t%s\n", r.Peer, r.text(), spread, ratio)
	}
	return w.Flush()
}

// over is the ratio to another peer in each round: what slows a round down mostly slows down both.
func (r result) over(other result) []float64 {
	var ratios []float64
	for i := range min(len(r.Rounds), len(other.Rounds)) {
		if we, they := float64(r.Rounds[i]), float64(other.Rounds[i]); we > 0 && they > 0 {
			ratios = append(ratios, we/they)
		}
	}
	return ratios
}

func (r result) heading() string {
	better := "more is better"
	if r.lessIsMore {
		better = "less is better"
	}
	return fmt.Sprintf("%s, %s, %s: %s (%s)", r.Server, networkName(r.RTT), r.title, r.Figure, better)
}

func networkName(rtt time.Duration) string {
	if rtt == 0 {
		return "loopback"
	}
	return "+" + rtt.String()
}

// text is the median for people.
func (r result) text() string {
	if math.IsNaN(r.median()) {
		return "never"
	}
	rounded, _ := strconv.ParseFloat(fmt.Sprintf("%.4g", r.median()), 64)
	return strings.TrimSpace(strconv.FormatFloat(rounded, 'f', -1, 64) + " " + r.Unit)
}

// charted reports whether r belongs in a chart. The other figures appear only in the tables.
func (r result) charted() bool { return r.Figure == latency.name || r.Figure == throughput.name }

// plot draws results: a bar for each peer's median, and a line for the spread over the rounds.
func plot(file string, results []result) error {
	const width, label, bars, line = 940, 210, 500, 20
	var b strings.Builder
	y, heading, most := 0, "", 0.0
	for i, r := range results {
		if h := r.heading(); h != heading {
			heading, most = h, 0
			for _, other := range results[i:] {
				if v := other.percentile(100); other.heading() == h && !math.IsNaN(v) { // not a number: it never happened
					most = max(most, v)
				}
			}
			y += 2 * line
			fmt.Fprintf(&b, `<text x="8" y="%d" font-weight="bold">%s</text>`+"\n", y-6, html.EscapeString(h))
		}
		color, text := "#8a94a6", r.text()
		if r.Peer == ours {
			color = "#2563eb"
		}
		fmt.Fprintf(&b, `<text x="%d" y="%d" text-anchor="end">%s</text>`+"\n", label-8, y+14, html.EscapeString(r.Peer))
		scale := func(v float64) float64 { return max(0, v) / most * bars }
		switch median := r.median(); {
		case r.Error != "":
			text = "cannot"
		case most > 0 && !math.IsNaN(median):
			fmt.Fprintf(&b, `<rect x="%d" y="%d" width="%.1f" height="%d" fill="%s"/>`+"\n", label, y+3, scale(median), line-6, color)
			fmt.Fprintf(&b, `<path d="M%.1f %dH%.1f" stroke="#111" stroke-width="2"/>`+"\n",
				label+scale(r.percentile(0)), y+10, label+scale(r.percentile(100)))
		}
		fmt.Fprintf(&b, `<text x="%d" y="%d">%s</text>`+"\n", label+bars+10, y+14, html.EscapeString(text))
		y += line
	}
	picture := fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="13">`+"\n"+
		`<rect width="100%%" height="100%%" fill="#fff"/>`+"\n%s</svg>\n", width, y+10, b.String())
	return os.WriteFile(file, []byte(picture), 0o644)
}
